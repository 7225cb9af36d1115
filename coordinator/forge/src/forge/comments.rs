//! Reads a pull request's comments, and keeps one comment of our own up to date.
//!
//! A user ID of 0 stands for a deleted or unknown account.

use http::Method;
use serde_json::json;

use super::Forge;
use crate::api::ApiRequest;
use crate::error::ForgeError;
use crate::model::{Comment, ForgeKind};
use crate::text;
use crate::wire::{CommentJson, UserJson};

impl Forge {
    /// Returns the comments of a pull request, oldest first, without GitLab's system notes.
    pub async fn comments(&self, number: u64) -> Result<Vec<Comment>, ForgeError> {
        let operation = format!("list the comments of pull request {number}");
        let mut path = self.comments_path(number);
        if self.api.kind == ForgeKind::GitLab {
            path.push_str("?order_by=created_at&sort=asc");
        }

        match self.pages.list::<CommentJson>(&self.api, &operation, &path).await {
            Ok(comments) => {
                Ok(comments.into_iter().filter_map(CommentJson::into_comment).collect())
            }
            Err(error) => {
                let collection =
                    if self.api.kind == ForgeKind::GitLab { "merge_requests" } else { "pulls" };
                Err(self.permanent_if_missing(error, &format!("{collection}/{number}")).await)
            }
        }
    }

    /// Sets our user's comment that starts with `marker` to `marker`, a line break and `body`.
    /// Creates the comment if there is none, and sends nothing if it is up to date.
    ///
    /// Every call reads the comments first. So a call can be repeated after any failure, even a
    /// lost response, and a deleted comment is created again.
    pub async fn upsert_comment(
        &self,
        number: u64,
        marker: &str,
        body: &str,
    ) -> Result<(), ForgeError> {
        let operation = format!("write the comment on pull request {number}");
        let text = text::fit_comment(self.api.kind, marker, body);
        let payload = json!({ "body": text });

        self.identify_token_user().await?;
        let mut comments = self.comments(number).await?;
        comments.retain(|comment| comment.body.starts_with(marker));
        // No person's name can end in `[bot]`.
        if let Some(bot) = self.api.bot_name()
            && let Some(own) = comments.iter().find(|comment| comment.author == bot)
        {
            self.token_user_id.get_or_init(|| own.author_id);
        }
        let is_ours = |comment: &&Comment| self.token_user_id.get() == Some(&comment.author_id);

        if !comments.iter().any(|comment| is_ours(&comment)) {
            let path = self.comments_path(number);
            let request = ApiRequest::new(&operation, Method::POST, &path).json(&payload);
            let new_comment: CommentJson =
                self.api.parse(&operation, &self.api.send(request).await?)?;
            let Some(new_comment) =
                new_comment.into_comment().filter(|comment| comment.author_id != 0)
            else {
                return Ok(());
            };
            // If the token may not query its user, only this reveals the ID, which identifies
            // earlier comments.
            self.token_user_id.get_or_init(|| new_comment.author_id);
            comments.push(Comment { body: text.clone(), ..new_comment });
        }

        let our_comments: Vec<_> = comments.iter().filter(is_ours).collect();
        let Some((oldest, duplicates)) = our_comments.split_first() else { return Ok(()) };
        if oldest.body.replace('\r', "").trim_end() != text {
            let method =
                if self.api.kind == ForgeKind::GitLab { Method::PUT } else { Method::PATCH };
            let path = self.comment_path(number, oldest.id);
            self.api.send(ApiRequest::new(&operation, method, &path).json(&payload)).await?;
        }

        for duplicate in duplicates {
            let path = self.comment_path(number, duplicate.id);
            self.api.send(ApiRequest::new(&operation, Method::DELETE, &path)).await?;
        }
        Ok(())
    }

    /// Returns the longest comment in characters, including the marker and its line break.
    /// [`Self::upsert_comment`] cuts off the rest.
    pub fn comment_chars_max(&self) -> usize {
        text::comment_chars_max(self.api.kind)
    }

    /// Looks up the token's user. Tokens of GitHub Apps and Actions, and Gitea tokens without the
    /// `read:user` scope, may not ask, so their user stays unknown until they create a comment.
    async fn identify_token_user(&self) -> Result<(), ForgeError> {
        if self.token_user_id.get().is_none() {
            match self.api.get::<UserJson>("look up the token's user", "user").await {
                Ok(user) if user.id() != 0 => _ = self.token_user_id.set(user.id()),
                Err(error) if !error.has_status(403) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    fn comments_path(&self, number: u64) -> String {
        match self.api.kind {
            ForgeKind::GitLab => format!("{}/merge_requests/{number}/notes", self.repository_path),
            _ => format!("{}/issues/{number}/comments", self.repository_path),
        }
    }

    fn comment_path(&self, number: u64, id: u64) -> String {
        match self.api.kind {
            ForgeKind::GitLab => format!("{}/{id}", self.comments_path(number)),
            _ => format!("{}/issues/comments/{id}", self.repository_path),
        }
    }
}
